"""Export and import of definitions in RabbitMQ's JSON format."""
