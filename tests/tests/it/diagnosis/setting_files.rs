//! Generated settings files, given to the programs that they are for. These must read what etcdsh reads, before and after
//! an edit, and the edit must change nothing else. `ETCDSH_SETTINGS_SEED` chooses other files.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use etcdsh_core::host::{EnvDialect, EtcdSettings, FileFormat, SettingEdit, SettingFiles, variable_for_flag};
use etcdsh_tests::machines::RealMachines;
use etcdsh_tests::{EtcdPrograms, list_etcd_releases};
use serde_json::Value as Json;

use super::setting_rules::MEMBER;

/// etcd logs these at its start. The last one takes any text.
const NAMES: [&str; 4] = ["max-wals", "max-snapshots", "snapshot-count", TOKEN];
const TOKEN: &str = "initial-cluster-token";
const TOKENS: [&str; 6] = ["plain", "two words", "it's", "a\"b\\c", "$HOME;#x", "50%"];

// In these forms, VAR, FLAG and VAL stand for a setting and its value, and OTHER for the variable of another setting.

const SHELL_FORMS: [&str; 27] = [
    "VAR=VAL\n",
    "VAR=VAL\n",
    "VAR=\"VAL\"\n",
    "  export VAR='VAL' # why; it's so\n",
    "VAR=\\\nVAL\n",
    "VAR=V\"A\"'L'\\ x\n",
    "# VAR=VAL \\\n",
    "VAR=VAL;OTHER=12\n",
    "export VAR=VAL OTHER=12\n",
    "VAR=VAL; export VAR\n",
    "VAR=VAL#x\n",
    "VAR=\n",
    "NOTE='\nVAR=VAL\n'\n",
    "NOTE=$(echo \")\" # VAR\n)\n",
    "VAR=$((10 + 3))\n",
    "VAR=${OTHER:-14}\n",
    "NOTE=\"is $VAR\"\n",
    ": ${VAR:=VAL}\n",
    "VAR=VAL true\n",
    "unset VAR\n",
    "if true; then\n  VAR=VAL\nfi\n",
    "false &&\n  VAR=VAL\n",
    "case a in\nb) VAR=VAL ;;\n(a) OTHER=12\nesac\n",
    "f() {\n  VAR=VAL\n}\n",
    "g() { VAR=VAL; }\nVAR=12\ng\n",
    "(\nVAR=VAL\n)\n",
    "eval 'VAR=VAL'\n",
];

const SYSTEMD_FORMS: [&str; 13] = [
    "VAR=VAL\n",
    "VAR=\"VAL\"\r\n",
    "  VAR = 'VAL' \n",
    "VAR=\\\nVAL\n",
    "VAR=VAL # why\n",
    "VAR=VAL;OTHER=12\n",
    "VAR=${OTHER}\n",
    "VAR=\"V\\$A\\L\"\n",
    "export VAR=VAL\n",
    "; VAR=VAL\n",
    "# why \\\nVAR=VAL\n",
    "NOTE=\"\nVAR=VAL\n\"\n",
    "ARGS=\"--FLAG VAL --pre-vote\"\n",
];
const DIRECTIVE_FORMS: [&str; 6] = [
    "Environment=VAR=VAL\n",
    "Environment=\"VAR=VAL\" NOTE='a b'\n",
    "Environment=VAR='VAL' \\\n  OTHER=12\n",
    "Environment=\"ARGS=--FLAG=VAL --pre-vote\"\n",
    "#Environment=VAR=VAL\n",
    "Environment=\n",
];
const ARGUMENT_FORMS: [&str; 7] = [
    " --FLAG=VAL",
    " \\\n  -FLAG VAL",
    " \"--FLAG=VAL\"",
    " '--FLAG' \"VAL\"",
    " \\\n# why\n --FLAG='VAL'",
    " --FLAG \\\n  VAL --pre-vote",
    " --cors ''",
];

const FLAG_FORMS: [&str; 9] = [
    "--FLAG=VAL\n",
    "--FLAG=VAL\n",
    "-FLAG=VAL\n",
    "--FLAG\nVAL\n",
    "-FLAG\nVAL\n",
    "--pre-vote\n--FLAG=VAL\n",
    "--initial-cluster-token\n--FLAG=VAL\n",
    "--FLAG=VAL\nVAL\n",
    "--pre-vote\ntrue\n",
];
const CONFIG_FORMS: [&str; 14] = [
    "FLAG: VAL\n",
    "FLAG: VAL\n",
    "\"FLAG\" :   VAL # why: so\r\n",
    "FLAG:\tVAL\n",
    "# FLAG: 12\nFLAG:\n  VAL\n\n",
    "FLAG: 'VAL' # why\n",
    "FLAG: >-\n  VAL\n\n# why\n",
    "FLAG: # none\n",
    "FLAG: &a VAL\nnote: *a\n",
    "note: |\n  FLAG: VAL\n",
    "note:\n  FLAG: VAL\n",
    "note: [\n  FLAG,\n  VAL\n] # why\n",
    "note:\n- FLAG: VAL\n",
    "client-transport-security: {auto-tls: false}\n",
];

struct FileGenerator(u64);

impl FileGenerator {
    #[expect(clippy::disallowed_methods, reason = "the variable is for the tests")]
    fn new() -> Self {
        FileGenerator(std::env::var("ETCDSH_SETTINGS_SEED").map_or(1, |seed| seed.parse().unwrap()))
    }

    fn draw(&mut self, count: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % count
    }

    fn choose<'i>(&mut self, items: &[&'i str]) -> &'i str {
        items[self.draw(items.len())]
    }

    /// Joins up to `most` forms. No value is a default of etcd.
    fn write(&mut self, forms: &[&str], most: usize) -> String {
        let mut text = String::new();
        for _ in 0..self.draw(most + 1) {
            let name = self.choose(&NAMES);
            let value = format!("{}{}", if name == TOKEN { "t" } else { "" }, 20 + self.draw(9));
            let form = self.choose(forms).replace("OTHER", &variable_for_flag(self.choose(&NAMES[..3])));
            text += &form.replace("VAL", &value).replace("VAR", &variable_for_flag(name)).replace("FLAG", name);
        }
        text
    }

    fn draw_edit(&mut self) -> SettingEdit {
        let name = self.choose(&NAMES);
        let value = if name == TOKEN { self.choose(&TOKENS) } else { "77" };
        SettingEdit::new(name, (self.draw(3) > 0).then_some(value))
    }
}

type FileTexts = Vec<(&'static str, FileFormat, String)>;
/// The values that are not empty, by the names of their flags, or else of their variables.
type RealValues = BTreeMap<String, String>;

fn read_files(files: &FileTexts) -> SettingFiles {
    let texts: Vec<_> = files.iter().map(|(path, format, text)| (*path, *format, text.as_str())).collect();
    SettingFiles::from_texts("a", &texts)
}

/// Compares all values that etcdsh claims to know, and returns their number.
fn compare_values(settings: &EtcdSettings, real: &RealValues, files: &FileTexts) -> usize {
    let mut compared = 0;
    for name in NAMES {
        let found = settings.find_setting(name);
        if found.is_none_or(|setting| !setting.is_unknown()) {
            assert_eq!(found.map(|setting| &setting.value), real.get(name), "{name} in {files:#?}");
            compared += 1;
        }
    }
    compared
}

/// `read_real` gives each set of files to the real program. It returns none for one with which that fails.
fn check_files(
    count: usize,
    generate: impl Fn(&mut FileGenerator) -> FileTexts,
    read_real: impl Fn(&[FileTexts]) -> Vec<Option<RealValues>>,
) {
    let mut generator = FileGenerator::new();
    let old: Vec<_> = (0..count).map(|_| generate(&mut generator)).collect();

    let mut compared = 0;
    let mut edits = Vec::new();
    let mut new = Vec::new();
    for (files, real) in old.iter().zip(read_real(&old)) {
        let read = read_files(files);
        let Some(real) = real else {
            assert!(read.settings().list_problems(None).iter().any(|problem| problem.is_fatal), "{files:#?}");
            continue;
        };
        compared += compare_values(read.settings(), &real, files);

        let edit = generator.draw_edit();
        if let Ok(plan) = read.plan_edits(std::slice::from_ref(&edit)) {
            let apply = |(path, format, text): &(&'static str, FileFormat, String)| {
                (*path, *format, plan.change.edit_text(path, text))
            };
            new.push(files.iter().map(apply).collect::<FileTexts>());
            edits.push((edit, plan.settings, real, files));
        }
    }
    assert!(compared > 2 * count && 2 * edits.len() > count, "{compared} values and {} edits", edits.len());

    for ((files, real), (edit, predicted, mut expected, old)) in new.iter().zip(read_real(&new)).zip(edits) {
        expected.remove(&edit.name);
        expected.extend(edit.value.clone().map(|value| (edit.name.clone(), value)));
        assert_eq!(real.as_ref(), Some(&expected), "{edit:?} in {old:#?} gives {files:#?}");

        compare_values(&predicted, &expected, files);
        compare_values(read_files(files).settings(), &expected, files);
    }
}

/// Reads the output of `env -0`, after any arguments with a zero byte each.
fn parse_process(arguments: &str, environment: &str) -> RealValues {
    let words: Vec<_> = arguments.split_terminator('\0').collect();
    let pairs = environment.split('\0').filter_map(|entry| entry.split_once('='));
    let variables: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();

    let settings = EtcdSettings::from_parts(&words, &variables, None).list_definitions();
    let notes = variables.into_iter().filter(|(name, _)| name == "NOTE");
    settings.into_iter().map(|setting| (setting.name, setting.value)).chain(notes).collect()
}

#[test]
fn sh_reads_generated_files_alike() {
    let generate = |generator: &mut FileGenerator| {
        vec![("env", FileFormat::Variables(EnvDialect::Shell), generator.write(&SHELL_FORMS, 4))]
    };
    let read = |files: &FileTexts| {
        let mut shell = Command::new("/bin/sh");
        let output =
            shell.env_clear().args(["-ac", "eval \"$0\"; exec /usr/bin/env -0", &files[0].2]).output().unwrap();
        output.stderr.is_empty().then(|| parse_process("", &String::from_utf8(output.stdout).unwrap()))
    };
    check_files(400, generate, |all| all.iter().map(read).collect());
}

#[test]
#[ignore = "slow"]
fn machine_systemd_reads_generated_files_alike() {
    let machines = RealMachines::boot("3.6");
    let probe = "#!/bin/sh\nprintf '%s\\0' \"$@\"; printf '<env>'; env -0; printf '<end>'\n";
    machines.run_shell(
        1,
        &format!("mkdir /probe; printf %s {} >/probe/etcd; chmod +x /probe/etcd", shell_words::quote(probe)),
    );

    let generate = |generator: &mut FileGenerator| {
        let directives = generator.write(&DIRECTIVE_FORMS, 2);
        let arguments = generator.write(&ARGUMENT_FORMS, 2);
        let unit = format!("[Service]\n{directives}ExecStart=/probe/etcd --name=a $ARGS{arguments}\nType=oneshot\n");
        let drop_in = format!("[Service]\n{}", generator.write(&DIRECTIVE_FORMS, 1));
        let variables = generator.write(&SYSTEMD_FORMS, 3);
        vec![
            ("service", FileFormat::Unit, unit),
            ("service.d/more.conf", FileFormat::Unit, drop_in),
            ("env", FileFormat::Variables(EnvDialect::Systemd), variables),
        ]
    };

    let read_all = |all: &[FileTexts]| {
        let mut script = "cd /run/systemd/system; rm -rf probe*; mkdir -p /probe/out; rm -f /probe/out/*".to_owned();
        for (at, files) in all.iter().enumerate() {
            let own = format!(
                "[Service]\nEnvironmentFile=%t/systemd/system/%N.env\nStandardOutput=file:/probe/out/{at:03}\n"
            );
            script += &format!("; mkdir probe{at}.service.d; printf %s '{own}' >probe{at}.service.d/own.conf");
            for (path, _, text) in files {
                script += &format!("; printf %s {} >probe{at}.{path}", shell_words::quote(text));
            }
        }

        let output = machines.run_shell(
            1,
            &format!("{script}; systemctl daemon-reload; systemctl start $(ls -d probe*.service); cat /probe/out/*"),
        );
        let processes = output.split("<end>").filter_map(|process| process.split_once("<env>"));
        let read: Vec<_> = processes.map(|(arguments, variables)| Some(parse_process(arguments, variables))).collect();
        assert_eq!(read.len(), all.len());
        read
    };
    check_files(120, generate, read_all);
}

/// Returns the values in the first line that a server logs about its start.
fn read_with_etcd(tools: &EtcdPrograms, files: &FileTexts) -> Option<RealValues> {
    let directory = tempfile::tempdir().unwrap();
    let (path, format, text) = &files[0];
    std::fs::write(directory.path().join(path), text).unwrap();
    let words = if *format == FileFormat::Config { vec!["--config-file", path] } else { text.lines().collect() };

    let mut command = Command::new(tools.program("etcd"));
    command.args(words).env_clear().env("GOMAXPROCS", "1").current_dir(directory.path());
    let mut server = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(server.stderr.take().unwrap()).lines().map(Result::unwrap);
    let start = lines.find(|line| line.contains("starting an etcd server"));
    server.kill().unwrap();
    server.wait().unwrap();

    let start: Json = serde_json::from_str(&start?).unwrap();
    let values =
        NAMES.map(|name| (name.to_owned(), start[name].as_str().map_or(start[name].to_string(), str::to_owned)));
    let is_default = |value: &str| ["5", "10000", "100000", "etcd-cluster"].contains(&value);
    Some(values.into_iter().filter(|(_, value)| !is_default(value)).collect())
}

#[test]
#[ignore = "slow"]
fn etcd_reads_generated_files_alike() {
    let generate = |generator: &mut FileGenerator| {
        if generator.draw(3) == 0 {
            let member = MEMBER.map(|(name, value)| format!("--{name}={value}\n")).concat();
            return vec![("flags", FileFormat::FlagLines, member + &generator.write(&FLAG_FORMS, 3))];
        }

        let member = MEMBER.map(|(name, value)| format!("{name}: {value}\n")).concat();
        let head = generator.choose(&["", "\u{feff}", "# é\n---\n"]);
        let tail = generator.choose(&["", "# end", "---\nmax-wals: 12\n"]);
        vec![("etcd.yml", FileFormat::Config, format!("{head}{member}{}{tail}", generator.write(&CONFIG_FORMS, 4)))]
    };

    // etcd 3.4 logs fewer values.
    for tools in list_etcd_releases().iter().filter(|tools| !tools.version.starts_with("3.4.")) {
        check_files(80, generate, |all| all.iter().map(|files| read_with_etcd(tools, files)).collect());
    }
}
