"""Rules for placing replicas on machines and disks, shared by brokers and tools. No I/O."""
