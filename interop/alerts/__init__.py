"""Times the shipped alerting rules, with real Celery workers, brokers and Prometheus."""
