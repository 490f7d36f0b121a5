"""Generates the compile-time checks of a release's Rust API."""
