"""Steps that tests of queue features share."""
