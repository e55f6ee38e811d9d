// Keeps Open MPI from network interfaces that do not lead to the other hosts, such as docker0. It would send
// to all addresses of a peer, and wait forever. The ranks cannot communicate yet, so the evidence is local:
// the launcher's daemon is already connected to the other hosts, through interfaces that work.
#pragma once

namespace lockstep::comm {

/// Call before MPI_Init. If the job has several hosts, excludes the interfaces that the daemon does not use
/// and that are virtual, link-local or without a carrier. Other network cards stay in use, because they may
/// be faster. Does nothing if the user or the site has selected interfaces.
void exclude_unreachable_interfaces();

/// Call before MPI_Init. If the job has one host, it excludes Open MPI's network transports, of which TCP
/// would listen on all interfaces. Does nothing if the user has listed the transports to use, or has excluded
/// shared memory.
void exclude_network_on_one_host();

}  // namespace lockstep::comm
