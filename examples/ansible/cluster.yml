---
# Installs, joins and upgrades the machines of the group fleet_cluster, one after the other.
#
#   ansible-playbook -i inventory.ini -e fleet_packages=/path/to/target/packages/VERSION cluster.yml
#
# fleet_packages   folder with the Debian packages that scripts/package made
# fleet_advertise  address of a machine for the other nodes; needed only if it has several
# fleet_data_dir   the setting data_dir, if a machine has another one
# fleet_voter      machine that creates join tokens; by default the first one that is a node
- name: Find the machines that are nodes already
  hosts: fleet_cluster
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check that the packages are there
      ansible.builtin.assert:
        that: query('fileglob', fleet_packages | default('.') ~ '/fleet-cluster_*.deb') | length == 1
        fail_msg: Set fleet_packages to a folder with exactly one fleet-cluster_*.deb, from scripts/package
        quiet: true

    - name: Look for the identity of a node
      ansible.builtin.stat:
        path: "{{ fleet_data_dir | default('/var/lib/fleet-cluster') }}/node.json"
        get_checksum: false
        get_mime: false
        get_attributes: false
      register: fleet_identity

- name: Install, join and upgrade node by node
  hosts: fleet_cluster
  become: true
  gather_facts: false
  serial: 1
  # A node that does not come back stops the run, so that the other nodes keep their majority.
  any_errors_fatal: true
  vars:
    fleet_files: "{{ query('fileglob', fleet_packages ~ '/fleet-*.deb') }}"
    # Without versions in their names, new files replace the previous ones.
    fleet_copies: >-
      {{ fleet_files | map('basename') | map('regex_replace', '_.*', '.deb')
         | map('regex_replace', '^', '/var/cache/fleet-cluster/') | list }}
    fleet_seen: "{{ groups.fleet_cluster | map('extract', hostvars) | selectattr('fleet_identity', 'defined') | list }}"
    fleet_nodes: "{{ fleet_seen | selectattr('fleet_identity.stat.exists') | map(attribute='inventory_hostname') | list }}"
    # A run with --limit has not seen all machines, and must not create a second cluster.
    fleet_is_first: >-
      {{ fleet_voter is undefined and not fleet_nodes and inventory_hostname == groups.fleet_cluster[0]
         and fleet_seen | length == groups.fleet_cluster | length }}
    fleet_address: "{{ ['--advertise', fleet_advertise] if fleet_advertise is defined else [] }}"
  tasks:
    - name: Make a folder for the packages
      ansible.builtin.file:
        path: /var/cache/fleet-cluster
        state: directory
        mode: "0755"

    - name: Copy the packages
      ansible.builtin.copy:
        src: "{{ item.0 }}"
        dest: "{{ item.1 }}"
        mode: "0644"
      loop: "{{ fleet_files | zip(fleet_copies) | list }}"
      loop_control:
        label: "{{ item.0 | basename }}"

    # The module apt would skip a package whose last upgrade stopped at a mistake in the settings.
    - name: Install or upgrade, and wait for the agents
      ansible.builtin.command:
        argv: "{{ ['apt-get', 'install', '--yes'] + fleet_copies }}"
      environment:
        DEBIAN_FRONTEND: noninteractive
        LC_ALL: C
      register: fleet_apt
      changed_when: "'Setting up ' in fleet_apt.stdout"

    # The same upgrade would probably end the agents of the next node, too.
    - name: Stop if the upgrade has ended agents
      ansible.builtin.fail:
        msg: "{{ fleet_ended | join(' ') }}. To go on with the other nodes, run the playbook again."
      vars:
        fleet_ended: >-
          {{ (fleet_apt.stdout_lines | default([]) + fleet_apt.stderr_lines | default([]))
             | select('search', 'agents ended during the upgrade') | list }}
      when: fleet_ended | length > 0

    - name: Create the cluster
      ansible.builtin.command:
        argv: "{{ ['fleet-cluster', 'init'] + fleet_address }}"
      when: fleet_is_first
      changed_when: true

    - name: Join the cluster
      when: not fleet_identity.stat.exists and not fleet_is_first
      block:
        # The tasks with the token show no output, so a task of its own shows their errors.
        - name: Ask a voter for the line that joins a machine
          ansible.builtin.command: fleet-cluster token create --ttl 10m --line
          delegate_to: "{{ fleet_voter | default((fleet_nodes + groups.fleet_cluster) | first) }}"
          register: fleet_line
          changed_when: true
          no_log: true

        - name: Run the line
          ansible.builtin.command:
            cmd: sh
            stdin: "{{ fleet_line.stdout }} {{ fleet_address | map('quote') | join(' ') }}"
          register: fleet_joined
          changed_when: true
          no_log: true
      rescue:
        - name: Show why the machine has not joined
          ansible.builtin.fail:
            msg: "{{ fleet_joined.stderr | default(fleet_line.stderr | default('no voter has answered')) }}"

    - name: Check that the daemon runs with its agents
      ansible.builtin.command: fleet-cluster node wait-ready
      changed_when: false
