---
# Reboots the machines of the group fleet_cluster, each as soon as the cluster can do without it.
#
#   ansible-playbook -i inventory.ini reboot.yml
#
# fleet_voter      machine whose command line reaches the cluster; by default the first one
# fleet_data_dir   the setting data_dir, if a machine has another one
- name: Reboot node by node
  hosts: fleet_cluster
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Read the name of the node
      ansible.builtin.slurp:
        src: "{{ fleet_data_dir | default('/var/lib/fleet-cluster') }}/node.json"
      register: fleet_node

    - name: Wait until the machine may shut down
      ansible.builtin.command:
        argv: [fleet-cluster, node, may-stop, "{{ (fleet_node.content | b64decode | from_json).name }}", --wait, 15m]
      delegate_to: "{{ fleet_voter | default(groups.fleet_cluster[0]) }}"
      changed_when: false

    - name: Reboot
      ansible.builtin.reboot:
        reboot_timeout: 1200
