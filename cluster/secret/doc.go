// Package secret derives the cluster's keys from files on each node: a shared secret or, for the
// links, certificates of a private authority.
//
// The first secret in the file is used for sending, and all are accepted. To rotate without
// interruption, do each step on all nodes: add the new secret, move it first, remove the old one.
// Nodes notice a change within seconds and keep their connections.
//
// HKDF-SHA256 derives a gossip key (AES-256) and an ed25519 TLS identity from each secret. The
// identity proves membership of the cluster, not which node it is.
//
// Ownership: Run polls the files in the caller's goroutine; what it found is
// swapped in at once, and all other methods may be called at any time. What is
// bounded: a file (64 KiB), secrets (8), their length (16 to 1,024 bytes). Logs
// and errors name key ids and line numbers, never a secret.
package secret
