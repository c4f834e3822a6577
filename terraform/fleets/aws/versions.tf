terraform {
  required_version = ">= 1.11"

  required_providers {
    causeway = {
      source = "causeway.invalid/causeway/causeway"
    }
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.10"
    }
  }
}

# Who it is, is in AWS_PROFILE or as your account has it. Each region names itself; this one is for what is in none.
# This block would override a caller's, so modules/fleet-aws is the same fleet without it.
provider "aws" {
  region = "us-east-1"
}
