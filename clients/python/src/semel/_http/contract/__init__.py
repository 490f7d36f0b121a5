"""The HTTP contract (docs/reference/http-contract.md) as pure functions. conformance/http/vectors pins them."""
