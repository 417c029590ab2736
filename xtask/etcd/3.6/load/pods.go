package main

import (
	"fmt"
	"math/rand/v2"
	"time"
)

const podTemplate = `{"kind":"Pod","apiVersion":"v1","metadata":{"name":"%[1]s","namespace":"%[2]s","uid":"%[3]s",` +
	`"creationTimestamp":"%[4]s","labels":{"app":"%[5]s"},"ownerReferences":[{"apiVersion":"apps/v1","kind":"ReplicaSet",` +
	`"name":"%[5]s","uid":"%[6]s","controller":true,"blockOwnerDeletion":true}]},"spec":{"containers":[{"name":"main",` +
	`"image":"registry.example/%[5]s","ports":[{"containerPort":8080,"protocol":"TCP"}],"resources":{"requests":` +
	`{"cpu":"100m","memory":"128Mi"}},"terminationMessagePath":"/dev/termination-log","terminationMessagePolicy":"File",` +
	`"imagePullPolicy":"IfNotPresent"}],"restartPolicy":"Always","terminationGracePeriodSeconds":30,"dnsPolicy":"ClusterFirst",` +
	`"serviceAccountName":"default","nodeName":"node-%[7]d","schedulerName":"default-scheduler","tolerations":[` +
	`{"key":"node.kubernetes.io/not-ready","operator":"Exists","effect":"NoExecute","tolerationSeconds":300}]},` +
	`"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True","lastTransitionTime":"%[4]s"},` +
	`{"type":"PodScheduled","status":"True","lastTransitionTime":"%[4]s"}],"hostIP":"10.0.0.%[7]d","podIP":"10.244.%[7]d.%[8]d",` +
	`"startTime":"%[4]s","containerStatuses":[{"name":"main","state":{"running":{"startedAt":"%[4]s"}},"ready":true,` +
	`"restartCount":0,"imageID":"registry.example/%[5]s@sha256:%[9]s","containerID":"containerd://%[10]s"}],"qosClass":"Burstable"}}`

// Returns a running pod. As in a real one, only names, IDs, times and addresses differ from those of other pods.
func makePod(number int) (string, string) {
	random := rand.New(rand.NewPCG(uint64(number), 0))
	id := func() string { return fmt.Sprintf("%016x%016x", random.Uint64(), random.Uint64()) }
	app, namespace := "app-"+id()[:10], fmt.Sprintf("n%02d", number%100)
	name := fmt.Sprintf("%s-%x", app, number)
	created := time.Unix(1_700_000_000+random.Int64N(10_000_000), 0).UTC().Format(time.RFC3339)
	pod := fmt.Sprintf(podTemplate, name, namespace, id(), created, app, id(), random.IntN(250), random.IntN(250), id()+id(), id()+id())
	return "/registry/pods/" + namespace + "/" + name, pod
}
