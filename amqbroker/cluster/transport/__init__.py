"""The inter-node protocol: message types, encoding and acknowledgements."""
