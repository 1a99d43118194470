name: Celery
command: ["{python}", -m, interop.celery_app, --variant, classic]
needs: '{python} -c "import celery"'
install: pip install celery
timeout_s: 240
checks:
  - worker_ready
  - task
  - task_error
  - many_tasks
  - big_task
  - chain
  - group
  - chord
  - retry
  - eta
  - expires
  - revoke
  - revoke_terminate
  - reject_on_worker_lost
  - worker_killed
  - inspect_ping
  - inspect_registered
  - inspect_active
  - inspect_scheduled
  - inspect_stats
  - rate_limit
  - pool_grow
  - add_consumer
  - cancel_consumer
  - events
  - lost_connection
  - shutdown
---
name: Celery, quorum queues
command: ["{python}", -m, interop.celery_app, --variant, quorum]
needs: '{python} -c "import celery; assert celery.VERSION >= (5, 5)"'
install: pip install 'celery>=5.5'
timeout_s: 240
checks:
  - worker_ready
  - task
  - task_error
  - many_tasks
  - chain
  - group
  - chord
  - delayed
  - many_delayed
  - retry
  - reject_on_worker_lost
  - worker_killed
  - lost_connection
  - shutdown
---
name: Celery, priorities
command: ["{python}", -m, interop.celery_app, --variant, priorities]
needs: '{python} -c "import celery; assert celery.VERSION >= (5, 5)"'
install: pip install 'celery>=5.5'
timeout_s: 240
checks:
  - worker_ready
  - task
  - priorities
  - worker_killed
  - shutdown
---
name: Celery, autoscale
command: ["{python}", -m, interop.celery_app, --variant, autoscale]
needs: '{python} -c "import celery; assert celery.VERSION >= (5, 5)"'
install: pip install 'celery>=5.5'
timeout_s: 240
checks:
  - worker_ready
  - task
  - autoscale
  - shutdown
---
name: Celery, a broker that restarts
command: ["{python}", -m, interop.celery_app, --variant, restart]
needs: '{python} -c "import celery; assert celery.VERSION >= (5, 5)"'
install: pip install 'celery>=5.5'
timeout_s: 240
checks:
  - worker_ready
  - task
  - broker_restarted
  - broker_killed
  - shutdown
