"""Simulation of a node that lags behind the others, by milliseconds or by seconds."""
