"""Export and import of definitions in RabbitMQ's format.

files.py parses a document from JSON or YAML (yaml_files.py), and fields.py lists its fields.
export.py produces a document, and rollback.py adapts it to a version of RabbitMQ. importer.py
validates a whole document before it changes anything: access.py and topology.py add steps to a plan
(plan.py), which is then applied.
"""
