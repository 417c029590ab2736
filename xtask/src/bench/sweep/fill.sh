# Fills an empty cluster for the sweep.
keys=$1 leases=$2 records=$3

# The backups come first, so that they are small.
rm -rf many "$XDG_STATE_HOME/etcdsh/changes"
etcdsh eval "for n in 0..=$records { etcd.backup_run(\"many\"); }"
./load -keys "$leases" -prefix /leased/ -leases -users "$records"
etcdsh eval "for n in 0..$records { etcd.put(\"/journal\", \"value\"); }"

./load -keys $((keys / 2)) -size 100 -prefix /app/
./load -keys $((keys / 2)) -size 100 -content kube
etcdsh keys /app/ --columns key,value --output jsonl > rows.jsonl
for name in kube-system n00; do
    object="{\"kind\": \"Namespace\", \"apiVersion\": \"v1\", \"metadata\": {\"name\": \"$name\"}}"
    etcdsh put "/registry/namespaces/$name" "$object" --allow kubernetes_key
done

# The sandbox's certificate names the user `client`.
for user in root client; do
    etcdsh user add $user --no-password
    etcdsh user grant $user root
done

echo secret > password
echo "$PWD/out/placed" > placed
mkdir -p "$XDG_CONFIG_HOME/etcdsh"
printf '[profiles.edited]\nendpoints = ["127.0.0.1:1"]\n' > "$XDG_CONFIG_HOME/etcdsh/config.toml"
