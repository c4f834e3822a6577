variable "given" {
  description = "The root's variables by name, as they were given."
  type        = any
}

variable "target" {
  description = "Target of a region that names none."
  type        = string
  default     = null
}
