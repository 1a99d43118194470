"""Simulation of two clusters that are joined by shovels and federation."""
