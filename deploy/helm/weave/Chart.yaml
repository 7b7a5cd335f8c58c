apiVersion: v2
name: weave
description: The weave pod network, with DNS, network policy and load balancers
type: application
version: 4.1.0-dev0
appVersion: 4.1.0.dev0
kubeVersion: ">=1.20.0-0"
keywords: [cni, network, network-policy, load-balancer]
