// Load writes keys for `cargo xtask bench`: a number of them at full speed, or endlessly at a steady rate.
package main

import (
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The default limit of operations in a transaction.
const batch = 128

var (
	keys    = flag.Int("keys", 5000, "number of keys")
	size    = flag.Int("size", 256, "size of each value in bytes")
	prefix  = flag.String("prefix", "bench/", "prefix of the keys")
	content = flag.String("content", "text", "text, binary, kube for Kubernetes objects in no order, or pods, which have their own size")
	writers = flag.Int("writers", 16, "number of concurrent transactions")
	rate    = flag.Int("rate", 0, "write this number of keys per second until killed")
	leases  = flag.Bool("leases", false, "give each key a lease of its own")
	users   = flag.Int("users", 0, "also add this number of users, each with a role of its own")
)

func main() {
	flag.Parse()
	tls, err := transport.TLSInfo{
		TrustedCAFile: os.Getenv("ETCDCTL_CACERT"),
		CertFile:      os.Getenv("ETCDCTL_CERT"),
		KeyFile:       os.Getenv("ETCDCTL_KEY"),
	}.ClientConfig()
	check(err)
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ","), TLS: tls})
	check(err)
	if *rate > 0 {
		writeSteadily(client)
	} else {
		writeAll(client)
	}
	addUsers(client)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func writeAll(client *clientv3.Client) {
	var busy sync.WaitGroup
	for writer := range *writers {
		busy.Go(func() {
			for start := writer * batch; start < *keys; start += *writers * batch {
				var puts []clientv3.Op
				for number := start; number < min(start+batch, *keys); number++ {
					puts = append(puts, makePut(client, number))
				}
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				_, err := client.Txn(ctx).Then(puts...).Commit()
				cancel()
				check(err)
			}
		})
	}
	busy.Wait()
}

func makePut(client *clientv3.Client, number int) clientv3.Op {
	key, value := makePair(number)
	if !*leases {
		return clientv3.OpPut(key, value)
	}
	lease, err := client.Grant(context.Background(), 24*60*60)
	check(err)
	return clientv3.OpPut(key, value, clientv3.WithLease(lease.ID))
}

func addUsers(client *clientv3.Client) {
	ctx := context.Background()
	for number := range *users {
		name := fmt.Sprintf("user%d", number)
		_, err := client.RoleAdd(ctx, name)
		check(err)
		_, err = client.UserAddWithOptions(ctx, name, "", &clientv3.UserAddOptions{NoPassword: true})
		check(err)
		_, err = client.UserGrantRole(ctx, name, name)
		check(err)
	}
}

// Prints the Unix time, the latency in seconds and the revision of each acknowledged write.
func writeSteadily(client *clientv3.Client) {
	// Without a limit, a cluster that has fallen behind would never respond in time again.
	pending := make(chan struct{}, 128)
	start := time.Now()
	for number := 0; ; number++ {
		time.Sleep(time.Until(start.Add(time.Duration(number) * time.Second / time.Duration(*rate))))
		if len(pending) == cap(pending) {
			continue
		}
		pending <- struct{}{}
		go func() {
			defer func() { <-pending }()
			// A request that was forwarded to a leader that died gets no response.
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			key, value := makePair(number % *keys)
			sent := time.Now()
			if response, err := client.Put(ctx, key, value); err == nil {
				fmt.Printf("%f %f %d\n", float64(time.Now().UnixMicro())/1e6, time.Since(sent).Seconds(), response.Header.Revision)
			}
		}()
	}
}

func makePair(number int) (string, string) {
	if *content == "pods" {
		return makePod(number)
	}
	const letters = "abcdefghijklmnopqrstuvwxyz0123456789-/.: "
	random, isText := rand.NewPCG(uint64(number), 0), *content != "binary"
	value := make([]byte, *size)
	for at := range value {
		value[at] = byte(random.Uint64())
		if isText {
			value[at] = letters[int(value[at])%len(letters)]
		}
	}
	if *content != "kube" {
		return fmt.Sprintf("%s%09d", *prefix, number), string(value)
	}
	// An odd factor gives each number a different name.
	namespace, name := fmt.Sprintf("n%02d", number%100), fmt.Sprintf("%08x", uint32(number)*2654435761)
	encode := func(data []byte) string {
		object := field(1, field(1, name)+field(3, namespace)) + field(2, field(1, "a")+field(2, string(data)))
		return "k8s\x00" + field(1, field(1, "v1")+field(2, "ConfigMap")) + field(2, object)
	}
	return "/registry/configmaps/" + namespace + "/" + name, encode(value[len(encode(nil)):])
}

// Returns a protobuf field with bytes.
func field(number byte, bytes string) string {
	return string(binary.AppendUvarint([]byte{number<<3 | 2}, uint64(len(bytes)))) + bytes
}
