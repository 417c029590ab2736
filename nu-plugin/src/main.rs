//! The plugin binary.

fn main() -> std::process::ExitCode {
    nu_plugin_etcd::run_plugin(etcdsh_core::catalogue::CATALOGUE)
}
