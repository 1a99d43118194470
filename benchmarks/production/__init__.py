"""The parts of cloud.py: simulated production conditions, a client, and workloads."""
