"""Definitions: virtual hosts, users, policies, parameters, exchanges, queues and bindings.

encoding.py and decoding.py convert them to and from journal records. apply.py applies the records
that a cluster's controller sends, and apply_config.py the configured ones. The other modules each
handle one kind of definition.
"""
