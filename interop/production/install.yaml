# Installs the bundles of the cluster's `directory` on all machines at once.
- hosts: all
  become: true
  gather_facts: false
  vars:
    ansible_python_interpreter: /usr/bin/python3
  tasks:
    - name: Copy the bundle
      ansible.builtin.copy:
        src: "{{ directory }}/{{ inventory_hostname }}.tgz"
        dest: /root/bundle.tgz
        mode: "0600"
    - name: Install it
      ansible.builtin.command: amqbroker cluster install --restart /root/bundle.tgz
      register: result
      changed_when: "'all files are up to date' not in result.stdout"
