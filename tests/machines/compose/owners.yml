# Three members whose user 1001 may write to directories of root only through the group root.
x-member: &member
  image: localhost/etcd
  user: "1001"
  command: etcd
x-settings: &settings
  ETCD_DATA_DIR: /data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380

services:
  a:
    <<: *member
    volumes: ["/srv/a:/data"]
    environment: { <<: *settings, ETCD_NAME: a, ETCD_ADVERTISE_CLIENT_URLS: "http://a:2379", ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://a:2380" }
  b:
    <<: *member
    volumes: ["/srv/b:/data"]
    environment: { <<: *settings, ETCD_NAME: b, ETCD_ADVERTISE_CLIENT_URLS: "http://b:2379", ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://b:2380" }
  c:
    <<: *member
    volumes: ["/srv/c:/data"]
    environment: { <<: *settings, ETCD_NAME: c, ETCD_ADVERTISE_CLIENT_URLS: "http://c:2379", ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://c:2380" }
