"""How a machine becomes a member by one line, and keeps a certificate for as long as it is one."""
