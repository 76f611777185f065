"""The container image, the Compose file and the Helm chart, run by real engines."""
