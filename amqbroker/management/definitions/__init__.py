"""Export and import of definitions in RabbitMQ's JSON format.

export.py produces a document, and rollback.py adapts it to a version of RabbitMQ. importer.py
validates a whole document before it changes anything: access.py and topology.py add steps to a plan
(plan.py), which is then applied.
"""
