"""The Prometheus endpoints.

table.py declares the metrics, and findings.py those that name the object of an alert. exposition.py
collects their values and renders the response.
"""
