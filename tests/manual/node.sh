# Runs on the operator's machine. Gives the first test machine etcdsh, and ssh access to the others.
node=root@10.99.0.1

# Unlike a package, this build may need a newer glibc than the machine has, so it brings its libraries.
mkdir build
strip -o build/etcdsh bin/etcdsh
ldd build/etcdsh | grep -o '/[^ ]*' | xargs cp -t build
tar -c build | ssh $node 'tar -x -C /opt'
ssh $node 'install /dev/stdin /usr/bin/etcdsh' <<'END'
#!/bin/sh
exec /opt/build/ld-* --library-path /opt/build /opt/build/etcdsh "$@"
END

ssh $node 'install -D -m 600 /dev/stdin .ssh/id_ed25519' <machines/key
ssh $node 'cat >.ssh/known_hosts' <machines/known_hosts
