terraform {
  required_version = ">= 1.11"

  required_providers {
    causeway = {
      source = "causeway.invalid/causeway/causeway"
    }
    digitalocean = {
      source  = "digitalocean/digitalocean"
      version = "~> 2.60"
    }
  }
}
