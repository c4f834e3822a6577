variable "name" {
  description = "Node name, in the form CODE-ORDINAL."
  type        = string
}

variable "machine_id" {
  description = "ID of the node's machine."
  type        = string
}

variable "arch" {
  description = "Architecture of the machine: amd64 or arm64."
  type        = string
}

variable "release" {
  description = "Release that a new machine installs, or null."
  type        = object({ source = string })
}

variable "problems" {
  description = "Reasons why the cloud cannot create the machine now, each with the valid choices."
  type        = list(string)
}

variable "predates_checks" {
  description = "Whether the node was created by a release of these modules that had no such checks."
  type        = bool
}
