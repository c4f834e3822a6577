output "prefix_lists" {
  description = "IDs of the managed prefix lists, by IP family."
  value       = { for family, list in aws_ec2_managed_prefix_list.mesh : family => list.id }
}
