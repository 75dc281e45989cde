apiVersion: v2
name: orchestra
description: Durable sessions of AI agents, as one cluster or as one region of a world
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.30.0-0"
