"""The HTTP contract, and the engine that the middleware and the route adapters share."""
