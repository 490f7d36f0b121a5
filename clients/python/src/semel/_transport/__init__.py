"""The transport layer: how a call reaches a node, with its retries and the queue of undelivered reports."""
