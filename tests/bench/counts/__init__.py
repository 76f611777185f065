"""The instructions, system calls, messages and syncs per transaction, beside their budgets."""
