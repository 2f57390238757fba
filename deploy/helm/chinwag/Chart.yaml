apiVersion: v2
name: chinwag
description: A leaderless, Dynamo-style key-value store that measures its own staleness
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
keywords: [database, key-value, dynamo]
