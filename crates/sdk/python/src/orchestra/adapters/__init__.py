"""Adapters that make the agents of other frameworks durable. Each module needs the extra of the same name."""
