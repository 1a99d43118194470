"""Tests of the interop tooling."""
