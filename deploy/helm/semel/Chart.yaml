apiVersion: v2
name: semel
description: "Replicated idempotency store: a retried request takes effect at most once"
type: application
version: 0.8.0
appVersion: "0.8.0"
# For the preStop sleep action and the StatefulSet's start ordinal.
kubeVersion: ">=1.30.0-0"
