"""Owns a key: the protocol of an attempt, its driver, and the queue of reports."""
