//! The operation `member put-file`.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;

use etcdsh_change::{ChangeArgs, ChangeReport};
use etcdsh_host::tls_files::{FileContent, TlsHost};

use super::host_selection::select_host;
use crate::ops::cert::files::ClusterFiles;
use crate::ops::cert::writes::{PRIVATE, PUBLIC, PlannedWrites, WantedFile};
use crate::ops::prelude::*;
use crate::ops::put::InputUnreadable;

const MAX_SIZE: usize = 1 << 20;

args! {
    pub struct Args(
        /// Member on whose host the files are written.
        member: MemberRef,
        /// Files on this host.
        files: Vec<PathBuf>,
    ) {
        /// Absolute path of each file on the member's host, or one directory that ends with a slash.
        to: Vec<String>,
        /// Text or bytes to write, in place of a file.
        value: Option<KeyBytes>,
    }
}

pub(crate) struct MemberPutFile;

impl Operation for MemberPutFile {
    const SPEC: OperationSpec = OperationSpec {
        name: "member put-file",
        summary: "Put files on the host of a member.",
        details: "All files are complete before the first is renamed into its place. A file that exists keeps its owner \
                  and mode, and a copy stays beside it for `change undo`. A new file gets the mode of the local one, or \
                  600 with `--value`. It belongs to the owner of its directory, or to etcd's user if a setting names it. \
                  A private key that is new, or replaces a file that all may read, gets 600 and etcd's user. No member \
                  restarts, and the cluster needs no quorum.\n\n\
                  The write is refused if a member could then not start, or its peers or the profile could not connect. \
                  A file may have up to 1 MiB; for a larger one, use `member exec`.",
        search: &["copy", "upload", "scp", "install", "certificate", "config"],
        runs_after_expiry: true,
        examples: &[
            example!(
                "Replace a certificate together with its key",
                member = "infra2",
                files = &["server.crt", "server.key"],
                to = &["/etc/etcd/pki/"]
            ),
            example!("Write one file", member = "infra2", files = &["bundle.crt"], to = &["/etc/etcd/pki/ca.crt"]),
        ],
        value_names: &[("files", "FILE"), ("to", "PATH,…"), ("value", "TEXT")],
        ..changes(Capability::Exec)
    };
    type Args = ChangeArgs<Args>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, mut given, options }: Self::Args) -> Result<ChangeReport> {
        let targets = list_targets(&args)?;
        // The journal must not have the content.
        given.remove("value");

        let plan = async {
            let host = select_host(ctx, &args.member).await?;
            let mut writes = PlannedWrites::default();
            for (at, path) in targets.iter().enumerate() {
                let (content, mode, about) = read_source(ctx, &args, args.files.get(at)).await?;
                let file = WantedFile { path, content: Some(content), mode, about };
                writes.add(ctx, Some(host.member_name()), file).await?;
            }
            Ok((writes, ClusterFiles::read_if_possible(ctx).await?))
        };
        let (writes, cluster) = ctx.run_cancellable(Box::pin(plan)).await.map_err(Error::mark_not_sent)?;
        writes.run(ctx, Self::SPEC.name, &cluster, given, &options).await
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }

    fn finish_report(report: ChangeReport) -> ChangeReport {
        report.join_summary()
    }
}

/// Returns the path on the host for each file, or for the value.
fn list_targets(args: &Args) -> Result<Vec<String>, BadArgument> {
    if args.files.is_empty() == args.value.is_none() {
        return Err(BadArgument::invalid("files", "and `--value` are alternatives", "pass local files, or `--value`"));
    }

    let mut targets = args.to.clone();
    if let [directory] = &args.to[..]
        && directory.ends_with('/')
    {
        let names = args.files.iter().filter_map(|file| file.file_name());
        targets = names.map(|name| format!("{directory}{}", name.to_string_lossy())).collect();
    }

    let is_file_path =
        |path: &String| path.starts_with('/') && !path.ends_with('/') && !path.contains(char::is_control);
    if targets.len() != args.files.len().max(1) || !targets.iter().all(is_file_path) {
        let help = "pass an absolute path for each file, or one directory that ends with a slash";
        return Err(BadArgument::invalid("to", "does not name a place for each file", help));
    }
    Ok(targets)
}

/// Returns the content of a file or of the value, with its mode and a description.
async fn read_source(ctx: &CallContext<'_>, args: &Args, file: Option<&PathBuf>) -> Result<(FileContent, u32, String)> {
    let (content, mode, about) = match file {
        Some(path) => {
            let (content, mode) = read_local_file(ctx, path).await?;
            (content, mode, format!("a copy of {}", escape_word(&path.to_string_lossy())))
        }
        None => (FileContent::new(args.value.clone().unwrap_or_default().0), PRIVATE, "the given value".to_owned()),
    };

    if content.0.len() > MAX_SIZE {
        let help = "copy a large file with `member exec`";
        return Err(
            BadArgument::invalid(if file.is_some() { "files" } else { "value" }, "is larger than 1 MiB", help).into()
        );
    }
    Ok((content, mode, about))
}

async fn read_local_file(ctx: &CallContext<'_>, path: &Path) -> Result<(FileContent, u32)> {
    let host = TlsHost::local(ctx.caller_dirs());
    if let Some(prediction) = ctx.prediction {
        let real_path = host.resolve_path(ctx, &path.to_string_lossy()).await?;
        if let Some(content) = prediction.predict_file(&host.machine_name(), &real_path, None) {
            return Ok((content, PUBLIC));
        }
    }

    let read = || {
        let file = std::fs::File::open(path)?;
        let mode = file.metadata()?.permissions().mode() & 0o755;
        let mut content = FileContent::new([]);
        file.take(MAX_SIZE as u64 + 1).read_to_end(&mut content.0)?;
        Ok((content, mode))
    };
    let origin = path.display().to_string();
    Ok(read().map_err(|source| InputUnreadable { argument: "files", what: "content", origin, source })?)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case::directory("a/x.crt x.key", "/pki/", Some("/pki/x.crt /pki/x.key"))]
    #[case::each("x y", "/a /b", Some("/a /b"))]
    #[case::too_few("x y", "/pki", None)]
    #[case::relative("x", "pki/x", None)]
    #[case::no_place("x", "", None)]
    #[case::no_file("", "/a", None)]
    fn each_file_needs_one_place(#[case] files: &str, #[case] to: &str, #[case] expected: Option<&str>) {
        let files = files.split_whitespace().map(PathBuf::from).collect();
        let to = to.split_whitespace().map(str::to_owned).collect();

        let targets = list_targets(&Args { member: MemberRef("m".into()), files, to, value: None });
        assert_eq!(targets.ok().map(|paths| paths.join(" ")).as_deref(), expected);
    }
}
