"""In-memory brokers that shovels and federation connect."""
