variable "name" {
  description = "Node name, in the form CODE-ORDINAL."
  type        = string
}

variable "seed" {
  description = "The node's resource `seed`. Its `input` is `tagged` unless earlier modules created the node."
  type        = object({ id = string, input = string })
}

variable "first_plan" {
  description = "Time of the first applied plan in which the node had this module."
  type        = string
}

variable "declared" {
  description = "The outputs `identity` and `user_data` of `node-boot`, and the SSH keys of the cloud account."
  type        = object({ identity = string, user_data = string, account_keys = list(string) })
}

variable "found" {
  description = "Current tags of the machine that has `node_tag`, from a data source. Empty if there is no such machine."
  type        = list(string)
}

variable "created" {
  description = "The machine's first-boot data and account keys, as its provider stores them."
  type        = object({ user_data = string, account_keys = optional(list(string), []) })
}
