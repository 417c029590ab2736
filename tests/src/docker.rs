//! Real Docker and Compose, on a machine that `tests/machines/nodes.sh` boots.

use crate::operator::OperatorMachine;
use crate::pages::read_page;
use crate::programs::find_tool;
use crate::{TestHome, find_etcd};

/// Boots machine 1 with Docker and the image `localhost/etcd`.
pub fn boot_docker_host() -> OperatorMachine {
    let args = [find_tool("docker-host").into(), find_etcd("3.6").directory.into(), "1".into()];
    let operator = OperatorMachine::start("nodes.sh", TestHome::new(), &args);
    operator.wait_for_sshd(1);
    operator.run_shell(1, &read_page("tests/machines/docker.sh"));
    operator
}
