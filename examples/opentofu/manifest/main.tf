# Runs `fleet-cluster apply` when the manifest has changed, or when one of its agents is missing.
# `tofu destroy` deletes no agent; `fleet-cluster delete FILE` does.

variable "manifest" {
  description = "Path of a manifest with one YAML document"
  type        = string
}

variable "files" {
  description = "Paths of the files that the manifest names with `from`"
  type        = set(string)
  default     = []
}

variable "options" {
  description = "Further options of `fleet-cluster apply`, like --reset"
  type        = list(string)
  default     = []
}

variable "fleet_ids" {
  description = "The unique id of each fleet, so that an apply changes no later fleet of its name"
  type        = list(string)
  default     = []
}

variable "api" {
  description = "URL at which the cluster serves its API as JSON. Its name should lead to all voters."
  type        = string
}

variable "viewer_token" {
  description = "Token that sees the manifest's fleets. OpenTofu's state keeps it, so use the role viewer."
  type        = string
  sensitive   = true
}

data "terraform_remote_state" "cluster" {
  backend = "http"
  config = {
    address = "${trimsuffix(var.api, "/")}/agents.tfstate"
    headers = { Authorization = "Bearer ${var.viewer_token}" }
    # Outlast the election after the loss of a node.
    retry_max      = 10
    retry_wait_max = 3
  }
}

locals {
  manifest = yamldecode(file(var.manifest))
  stated = flatten([
    for fleet, entry in local.manifest.fleets : [
      for name, agent in try(merge(entry.agents), {}) : try(agent.count, null) == null
      ? ["${fleet}/${name}"]
      # One `range` gives at most 1,024 numbers.
      : flatten([
        for first in range(0, agent.count, 1000) :
        [for index in range(first, min(first + 1000, agent.count)) : "${fleet}/${name}-${index + 1}"]
      ])
    ]
  ])
  missing = setsubtract(local.stated, data.terraform_remote_state.cluster.outputs.agents)
}

resource "terraform_data" "applied" {
  triggers_replace = {
    manifest = sha256(jsonencode(local.manifest))
    files    = { for path in var.files : path => filesha256(path) }
    options  = var.options
    # The time is unknown during a plan, which forces the replacement. The stored text is always
    # empty, so the plan after the repair shows no change.
    missing_agents = length(local.missing) > 0 ? substr(timestamp(), 0, 0) : ""
  }

  provisioner "local-exec" {
    interpreter = concat(["fleet-cluster", "apply"], formatlist("--if-id=%s", var.fleet_ids), var.options, ["--file"])
    command     = var.manifest
  }
}
