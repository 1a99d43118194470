"""Unit tests of the wire protocol, and property-based comparisons with pamqp."""
