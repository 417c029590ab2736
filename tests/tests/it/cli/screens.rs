//! The common screens on a real terminal of 80 columns. `tests/screens/` has them, with placeholders for what differs
//! between runs.

use etcdsh_core::output::display::wrap_text;
use etcdsh_tests::pages::compare_page;
use etcdsh_tests::{ProgramOutput, TEST_HOST_CODES, TestCluster, with_tls};

use crate::fixtures::terminal::TestTerminal;

const WIDTH: u16 = 80;

struct ScreenRecorder {
    cluster: TestCluster,
    page: String,
}

impl ScreenRecorder {
    fn start() -> Self {
        let cluster = TestCluster::start("3.6", with_tls(3));
        cluster.wait_for_storage_version();
        cluster.write_config("profile = \"sandbox\"");
        ScreenRecorder { cluster, page: String::new() }
    }

    fn open_terminal(&self, line: &str) -> TestTerminal {
        let mut command = self.cluster.etcdsh_command();
        command.args(shell_words::split(line).unwrap());
        if line == "doctor" {
            command.args(["--sample", "1s", "--ignore", &format!("leader_unstable,{}", TEST_HOST_CODES.join(","))]);
        }
        TestTerminal::start(&command, 60, WIDTH)
    }

    fn read_screen(&self, line: &str) -> String {
        let mut terminal = self.open_terminal(line);
        terminal.wait_for_exit();
        terminal.read_screen()
    }

    fn record(&mut self, line: &str, most_lines: usize) {
        let screen = self.read_screen(line);
        self.add_screen(line, &screen, most_lines);
    }

    /// Records a screen in which the order of the members depends on the leader.
    fn record_in_any_order(&mut self, line: &str, most_lines: usize) {
        let screen =
            (1..=3).fold(self.read_screen(line), |text, number| text.replace(&format!("infra{number}"), "MEMBER"));
        self.add_screen(line, &screen, most_lines);
    }

    fn add_screen(&mut self, line: &str, screen: &str, most_lines: usize) {
        let lines: usize =
            screen.trim_end().lines().map(|line| line.chars().count().div_ceil(WIDTH.into()).max(1)).sum();
        assert!(lines <= most_lines, "{line} takes {lines} lines:\n{screen}");
        self.page += &format!("$ etcdsh {line}\n");
        // The lengths of the figures decide where lines break, so they are wrapped again.
        for paragraph in screen.trim_end().replace("\n ", " ").lines() {
            self.page +=
                &(wrap_text(&mask_figures(paragraph, self.cluster.home().to_str().unwrap()), Some(WIDTH), 2) + "\n");
        }
        self.page.push('\n');
    }
}

fn mask_figures(line: &str, home: &str) -> String {
    if line.starts_with("Not checked: ") {
        return "Not checked: SUBJECTS".to_owned();
    }
    let mut words: Vec<String> = Vec::new();
    for token in line.split_whitespace() {
        let word = token.trim_end_matches(['.', ',', ':', ';', ')', '`']);
        let mask = match word {
            "µs" | "ms" | "s" | "min" => "TIME",
            "B" | "kB" | "MB" => "SIZE",
            "leader" | "follower" if !line.contains(" the ") => "ROLE",
            _ if word.starts_with(home) => "PATH",
            _ if word.starts_with("https://") => "URL",
            _ if word.starts_with("3.6.") => "VERSION",
            _ if word.contains("Z-") => "RUN",
            _ if word.len() > 11 && word.chars().all(|digit| digit.is_ascii_hexdigit()) => "HEX",
            _ if words.last().is_some_and(|last| last.ends_with("revision")) && word.parse::<u64>().is_ok() => "N",
            _ => word,
        };
        if matches!(mask, "TIME" | "SIZE") {
            words.pop();
        }
        words.push(format!("{mask}{}", &token[word.len()..]));
    }
    // A quick change does not say how long it took.
    words.join(" ").replace("TIME TIME", "TIME").replace(" in TIME", "")
}

#[test]
fn page_of_everyday_screens_is_current() {
    let mut screens = ScreenRecorder::start();
    screens.record("doctor", 3);
    for (line, most_lines) in [
        ("health", 5),
        ("quorum", 1),
        ("member list", 6),
        ("can restart infra1", 1),
        ("put /app/greeting hello --dry-run", 2),
        ("put /app/greeting hello", 2),
        ("put /service/production-cluster/members/postgres-1 '{\"role\":\"primary\"}'", 2),
        ("edit /service/production-cluster/members/postgres-1 --merge '{\"role\":\"replica\"}'", 10),
        ("keys", 4),
        ("ls /", 3),
        ("delete /app/greeting", 2),
        ("delete /app/greeting", 1),
        ("lease grant 600", 2),
        ("role add app", 1),
        ("role add app", 1),
        ("role grant app --prefix /app/ --access read", 2),
        ("user add ann --no-password", 1),
        ("user grant ann app", 1),
        ("user delete ann", 1),
        ("eval 'etcd.put(\"/b\", \"1\")'", 2),
    ] {
        screens.record(line, most_lines);
    }
    screens.record_in_any_order("snapshot save saved.db", 3);
    screens.record("snapshot verify saved.db", 1);
    screens.record("compact --keep 0", 2);
    screens.record_in_any_order("defrag", 6);
    screens.record_in_any_order("restore cluster saved.db --allow cluster_serves --dry-run", 10);
    screens.record_in_any_order("restore cluster saved.db --allow cluster_serves", 16);
    compare_page("tests/screens/everyday.txt", &screens.page);
}

#[test]
fn page_of_outage_screens_is_current() {
    let mut screens = ScreenRecorder::start();
    screens.record("put /a 1", 2);
    let wipe = |screens: &ScreenRecorder, name: &str| {
        screens.cluster.kill(&[name]);
        std::fs::remove_dir_all(screens.cluster.member(name).data_dir().join("member")).unwrap();
    };
    wipe(&screens, "infra3");
    screens.cluster.wait_until_serving(&["infra1", "infra2"]);
    screens.record("health", 7);
    screens.record("doctor", 8);
    screens.record("member replace infra3", 6);
    screens.cluster.run_etcdctl_on("infra1", &["put", "/a", "2"]);
    wipe(&screens, "infra2");
    wipe(&screens, "infra3");
    screens.cluster.wait_for_lost_leader("infra1");
    screens.record("health", 10);
    screens.record("doctor", 10);
    screens.record("cluster recover", 16);
    compare_page("tests/screens/outage.txt", &screens.page);
}

#[test]
fn watch_repeats_the_profile_in_the_next_step() {
    let screens = ScreenRecorder::start();
    screens.cluster.kill(&["infra2", "infra3"]);

    for name in ["health", "top"] {
        let mut command = screens.cluster.etcdsh_command();
        command.args([name, "--watch", "-P", "sandbox"]);
        let mut terminal = TestTerminal::start(&command, 60, 300);
        terminal.wait_for_text("--profile sandbox");
        terminal.type_in("\x03");
        terminal.wait_for_exit();
    }
}

#[test]
fn watch_redraws_in_place_and_needs_a_terminal() {
    let screens = ScreenRecorder::start();
    let mut terminals = ["health --watch", "status --watch"].map(|line| screens.open_terminal(line));
    terminals.iter().for_each(|terminal| drop(terminal.wait_for_text("3 of 3")));
    screens.cluster.kill(&["infra3"]);
    for terminal in &mut terminals {
        assert!(!terminal.wait_for_text("2 of 3").contains("3 of 3"));
        terminal.type_in("\x03");
        terminal.wait_for_exit();
        let screen = terminal.read_screen();
        assert!(screen.matches("sandbox").count() == 1 && !screen.contains("Ctrl-C"), "{screen}");
    }
    let mut command = screens.cluster.etcdsh_command();
    assert_eq!(ProgramOutput::run(command.args(["health", "--watch", "--profile", "sandbox"])).status.code(), Some(2));
}
