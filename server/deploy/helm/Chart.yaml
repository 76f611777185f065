apiVersion: v2
name: basalt
description: A distributed SQL database that is compatible with the PostgreSQL wire protocol
type: application
# The release workflow replaces both versions with that of the server.
version: 0.0.0
appVersion: "0.0.0"
# The disruption budget and the spread constraints use fields that are stable since 1.31.
kubeVersion: ">=1.31.0-0"
keywords: [database, sql, postgresql, raft]
