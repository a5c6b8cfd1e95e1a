apiVersion: v2
name: neurocache
description: An HTTP cache whose pods share cached objects and are purged together
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.25.0-0"
