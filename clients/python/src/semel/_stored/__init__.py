"""Key names, fingerprint schemes and readers of stored values. What they derive and accept never changes."""
