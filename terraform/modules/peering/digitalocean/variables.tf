variable "attach" {
  description = "The `attach` output of `region/digitalocean`."
  type        = object({ name = string, tag = string })
}

variable "peer_cidrs" {
  description = "Addresses of all nodes, from `plan`. They may reach `port`."
  type        = list(string)
}

variable "operator_cidrs" {
  description = "Networks of the operators. They may reach `port` and `operator_ports`."
  type        = list(string)
  default     = []
}

variable "port" {
  description = "Mesh port, on which nodes connect to each other."
  type        = number
  default     = 7443
}

variable "operator_ports" {
  description = "Ports that only operators may reach."
  type        = list(number)
  default     = []
}
