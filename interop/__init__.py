"""The interoperability suite, which runs third-party clients through a common checklist."""
