# What people let Puppet do with RabbitMQ. The second run changes nothing.
rabbitmq_vhost { 'shop': ensure => present }
rabbitmq_plugin { ['rabbitmq_management', 'rabbitmq_consistent_hash_exchange']: ensure => present }

rabbitmq_user { 'ann':
  password => 's3cret',
  admin    => true,
  tags     => ['monitoring', 'policymaker'],
}
rabbitmq_user { ['bob', 'eve']: password => 's3cret' }
rabbitmq_user_permissions { 'ann@shop':
  configure_permission => '.*',
  read_permission      => '.*',
  write_permission     => '.*',
}
rabbitmq_user_permissions { 'bob@shop': read_permission => '^q\.' }
rabbitmq_policy { 'short@shop':
  pattern    => '^q\.',
  applyto    => 'queues',
  priority   => 3,
  definition => { 'max-length' => '1000', 'overflow' => 'reject-publish' },
}
rabbitmq_parameter { 'other@shop':
  component_name => 'federation-upstream',
  value          => { 'uri' => 'amqp://ann:s3cret@localhost', 'expires' => '3600000' },
}

Rabbitmq_exchange { user => 'ann', password => 's3cret' }
Rabbitmq_queue { user => 'ann', password => 's3cret' }
Rabbitmq_binding { user => 'ann', password => 's3cret' }
rabbitmq_exchange { 'orders@shop': type => 'topic', durable => true }
rabbitmq_exchange { 'old@shop': type => 'fanout' }
rabbitmq_queue { 'q.old@shop': }
rabbitmq_queue { 'q.orders@shop':
  arguments => { 'x-message-ttl' => 60000, 'x-dead-letter-exchange' => 'old' },
}
rabbitmq_binding { 'orders@q.orders@shop':
  destination_type => 'queue',
  routing_key      => 'orders',
  arguments        => {},
}
