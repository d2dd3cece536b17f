---
# Applies a manifest, and reports a change only if there was one. `--check` shows the plan.
#
#   ansible-playbook apply.yml -e fleet_manifest=$PWD/shop.yaml
#
# It runs fleet-cluster on this machine, with a context of the role deployer.
#
# fleet_manifest   absolute path of a manifest, or of a directory with manifests
# fleet_options    list of further options that `plan` and `apply` share, like [--reset] or [--if-absent]
# fleet_ids        list with the unique id of each fleet, so that the play changes no later fleet of its name
- name: Apply a manifest
  hosts: localhost
  gather_facts: false
  vars:
    fleet_verb: "{{ 'plan' if ansible_check_mode else 'apply' }}"
    fleet_words: "{{ fleet_ids | default([]) | map('regex_replace', '^', '--if-id=') | list + fleet_options | default([]) }}"
  tasks:
    - name: Make the fleets as the manifest states them
      ansible.builtin.command:
        argv: "{{ ['fleet-cluster', fleet_verb, '-o', 'json', '--file', fleet_manifest] + fleet_words }}"
      check_mode: false
      register: fleet_result
      # `plan` exits with 1 if something would change, and also for steps at which `apply` would fail.
      failed_when: >-
        fleet_result.rc not in ([0, 1] if ansible_check_mode else [0])
        or fleet_result.stdout | from_json | selectattr('change', 'match', 'stays stopped|cannot') | list | length > 0
      # The list also has what the manifest does not state, and waits for earlier changes.
      changed_when: >-
        fleet_result.stdout | default('[]', true) | from_json
        | rejectattr('change', 'in', ['not stated', 'wait for', 'stays stopped']) | list | length > 0

    - name: Show the steps
      ansible.builtin.debug:
        msg: "{{ fleet_result.stdout | from_json }}"
      when: fleet_result is changed
