# What people let Ansible do with RabbitMQ. The second run changes nothing.
- hosts: localhost
  gather_facts: false
  tasks:
    - name: a virtual host
      community.rabbitmq.rabbitmq_vhost: {name: shop, tracing: true}
    - name: a user who may do everything in it
      community.rabbitmq.rabbitmq_user:
        user: ann
        password: s3cret
        tags: monitoring,management
        permissions:
          - {vhost: shop, configure_priv: .*, write_priv: .*, read_priv: .*}
        topic_permissions:
          - {vhost: shop, exchange: amq.topic, write_priv: '^a\.', read_priv: .*}
    - name: another password
      community.rabbitmq.rabbitmq_user:
        user: ann
        password: another
        update_password: always
        tags: monitoring,management
        permissions:
          - {vhost: shop, configure_priv: .*, write_priv: .*, read_priv: .*}
        topic_permissions:
          - {vhost: shop, exchange: amq.topic, write_priv: '^a\.', read_priv: .*}
    - name: a user without a password
      community.rabbitmq.rabbitmq_user: {user: bob, vhost: /, read_priv: '^q\.'}
    - name: no guest
      community.rabbitmq.rabbitmq_user: {user: guest, state: absent}
    - name: a policy
      community.rabbitmq.rabbitmq_policy:
        name: short
        vhost: shop
        pattern: '^q\.'
        apply_to: queues
        priority: 3
        tags: {max-length: 1000, overflow: reject-publish}
    - name: a parameter
      community.rabbitmq.rabbitmq_parameter:
        component: federation-upstream
        name: other
        value: '{"uri": "amqp://ann:s3cret@localhost", "expires": 3600000}'
    - name: a global parameter
      community.rabbitmq.rabbitmq_global_parameter:
        name: mqtt_default_vhosts
        value: '{"O=client,CN=guest": "/"}'
    - name: limits of a virtual host
      community.rabbitmq.rabbitmq_vhost_limits: {vhost: shop, max_connections: 64}
    - name: limits of a user
      community.rabbitmq.rabbitmq_user_limits: {user: ann, max_connections: 64, max_channels: 256}
    - name: a plug-in
      community.rabbitmq.rabbitmq_plugin: {names: "rabbitmq_management,rabbitmq_consistent_hash_exchange"}
    - name: a feature flag
      community.rabbitmq.rabbitmq_feature_flag: {name: quorum_queue}

- hosts: localhost
  gather_facts: false
  tags: [never, maintenance]
  tasks:
    - name: into maintenance
      community.rabbitmq.rabbitmq_upgrade: {action: drain}
      register: drained
    - name: it is there already
      community.rabbitmq.rabbitmq_upgrade: {action: drain}
      register: drained_again
    - name: out of maintenance
      community.rabbitmq.rabbitmq_upgrade: {action: revive}
      register: revived
    - name: it is out already
      community.rabbitmq.rabbitmq_upgrade: {action: revive}
      register: revived_again
    - name: an upgrade's other steps
      community.rabbitmq.rabbitmq_upgrade: {action: "{{ item }}"}
      loop: [await_online_quorum_plus_one, await_online_synchronized_mirror, post_upgrade]
    - name: each only once
      ansible.builtin.assert:
        that:
          - drained.changed and not drained_again.changed
          - revived.changed and not revived_again.changed
