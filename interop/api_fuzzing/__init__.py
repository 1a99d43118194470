"""Schemathesis sends valid and invalid requests that it generates from the OpenAPI document."""
