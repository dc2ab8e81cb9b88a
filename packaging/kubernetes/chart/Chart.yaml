apiVersion: v2
name: torus
description: Replicated block volumes from a Torus cluster
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">= 1.34.0-0"
