# A kind of set.sh: etcd with flags, in an image without a shell, as in the guide on etcd.io. It is ready only with a quorum.
#
#   tls    Clients and peers need certificates. The caller puts ca.crt and {member,client}.{crt,key} into /var/sets/NS.
#          The pods mount the Secret `etcd-member`, but not `etcd-client`.
#   auth   The root password is the key `password` of the Secret `etcd-root`, which the pods do not use.
service=etcd selector='app: etcd' labels='app: etcd' data_path=

create_dependencies() {
    for name in $(choose tls 'member client'); do
        kubectl create secret generic "etcd-$name" --type kubernetes.io/tls \
            --from-file={"$dir/ca.crt",tls.crt="$dir/$name.crt",tls.key="$dir/$name.key"}
    done
    ! has auth || kubectl create secret generic etcd-root --from-literal "password=$password"
}

print_pod() {
    local tls=(--{,peer-}{client-cert-auth,trusted-ca-file=/etc/tls/ca.crt,cert-file=/etc/tls/tls.crt,key-file=/etc/tls/tls.key})
    cat <<END
securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
containers:
- name: etcd
  image: localhost/etcd:plain
  securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
  resources: {requests: {memory: 32Mi}, limits: {memory: 512Mi}}
  ports: [{name: etcd-client, containerPort: 2379}, {name: etcd-server, containerPort: 2380}, {name: etcd-metrics, containerPort: 8080}]
  env:
  - {name: K8S_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
  - {name: HOSTNAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: SERVICE_NAME, value: $service}
  - {name: URI_SCHEME, value: $scheme}
  command: [/usr/local/bin/etcd]
  args:
  - --name=\$(HOSTNAME)
  - --data-dir=/data
  - --wal-dir=/data/wal
  - --listen-client-urls=\$(URI_SCHEME)://0.0.0.0:2379
  - --listen-peer-urls=\$(URI_SCHEME)://0.0.0.0:2380
  - --listen-metrics-urls=http://0.0.0.0:8080
  - --advertise-client-urls=\$(URI_SCHEME)://\$(HOSTNAME).\$(SERVICE_NAME).\$(K8S_NAMESPACE).svc.cluster.local:2379
  - --initial-advertise-peer-urls=\$(URI_SCHEME)://\$(HOSTNAME).\$(SERVICE_NAME).\$(K8S_NAMESPACE).svc.cluster.local:2380
  - --initial-cluster=$(list_peers)
  - --initial-cluster-state=new
  - --initial-cluster-token=etcd-\$(K8S_NAMESPACE)
  - --bcrypt-cost=4
$(! has tls || printf '  - %s\n' "${tls[@]}")
  readinessProbe: {httpGet: {path: /readyz, port: 8080}, periodSeconds: 5, timeoutSeconds: 5}
  livenessProbe: {httpGet: {path: /livez, port: 8080}, initialDelaySeconds: 15, periodSeconds: 20, timeoutSeconds: 5}
  volumeMounts:
  - {name: data, mountPath: /data}
  $(choose tls '- {name: tls, mountPath: /etc/tls, readOnly: true}')
volumes:
$(choose tls '- {name: tls, secret: {secretName: etcd-member}}')
END
}

finish_set() {
    has auth || return 0
    etcdctl 0 user add "root:$password"
    etcdctl 0 auth enable
}
