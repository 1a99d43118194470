"""Code that tests, interop suites and benchmarks share. See docs/internals/TESTS.md."""
