"""The scenarios, with one module per topic. `catalogue` loads them all."""
