"""Generated handlers under failures. See conformance/handlers.md."""
