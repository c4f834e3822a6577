variable "fleet" {
  description = "The output `drift` of the module `operate`, or of a root that you use as a module."
  type        = object({ program = list(string), applied = string })
}

variable "module_address" {
  description = "Address of the module `operate`, for the command that the warning names."
  type        = string
  default     = "module.operate"
}

variable "fail_on_drift" {
  description = "Whether drift is also a planned change, so that `terraform plan -detailed-exitcode` exits with 2. An apply then fails unless it repairs the drift."
  type        = bool
  default     = false
  nullable    = false
}
