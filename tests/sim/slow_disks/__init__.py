"""Simulation of disks whose writes take seconds."""
