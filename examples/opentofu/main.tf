# Applies shop.yaml. Needs fleet-cluster with a context of the role deployer, and no provider.
#
#   export TF_VAR_api=https://bots.example.com
#   export TF_VAR_viewer_token=$(fleet-cluster access grant tofu --role viewer --token)
#   tofu init && tofu apply

variable "api" {
  type = string
}

variable "viewer_token" {
  type      = string
  sensitive = true
}

variable "fleet_ids" {
  type    = list(string)
  default = []
}

module "shop" {
  source       = "./manifest"
  manifest     = "${path.module}/shop.yaml"
  fleet_ids    = var.fleet_ids
  api          = var.api
  viewer_token = var.viewer_token
}
