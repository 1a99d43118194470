"""Certificates, identity providers and authorization services."""
