#!/bin/bash
# import-layer.sh IMAGE FIELDS: imports ./layer.tar into the containerd of a node, with these JSON fields in its configuration.
set -euo pipefail
printf '{"architecture": "%s", "os": "linux", "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]},
    "config": {"Env": ["PATH=%s/usr/local/bin:/usr/sbin:/usr/bin", "GOMAXPROCS=1"], %s}}' \
    "$(dpkg --print-architecture)" "$(sha256sum layer.tar | cut -c-64)" "${IMAGE_BIN:+$IMAGE_BIN:}" "$2" >config.json
printf '[{"Config": "config.json", "RepoTags": ["%s"], "Layers": ["layer.tar"]}]' "$1" >manifest.json
tar -c config.json manifest.json layer.tar | ctr -n k8s.io images import -
