"""The suites that test the broker with third-party software. `make help` lists them."""
