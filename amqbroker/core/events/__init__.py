"""The events that a broker reports about itself.

exchange.py publishes them to clients, and backlog.py enqueues those messages without prolonging a
turn. audit.py selects the events for the stored event log (history/).
"""
