#!/usr/bin/env -S etcdsh run
//! Prints one line with the health of each member, in the format of the runbook. Exits with code 0 only if the cluster
//! is healthy.
//!
//! When to use: as the first step whenever something is wrong, and in scheduled checks.
//! Command: etcdsh run --profile NAME scripts/health.rhai

options(#{});
let urls = #{};
for member in etcd.member_list() {
    urls[member.member_id] = member.client_urls.join(" ");
}

let healthy = true;
for row in etcd.health() {
    let id = row.member_id;
    healthy = healthy && row.verdict in ["healthy", "not_reached"];
    print(switch row.verdict {
        "healthy" => `member ${id} is healthy: got healthy result from ${row.endpoint}`,
        "degraded" => `member ${id} is unhealthy: got unhealthy result from ${row.endpoint}: ${row.error}`,
        "unstarted" => `member ${id} is unreachable: no available published client urls`,
        _ => `member ${id} is unreachable: [${urls.get(id) ?? ""}] are all unreachable`,
    });
}

if healthy {
    print("cluster is healthy");
} else {
    print("cluster is degraded");
    exit(1);
}
