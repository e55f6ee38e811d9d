// Keeps a rank alive when a peer dies, so that it can save a checkpoint.
#pragma once

namespace lockstep::comm {

/// Call after MPI_Init, in a process that Lockstep owns. A broken connection then neither raises a fatal
/// SIGPIPE nor makes Open MPI abort; the heartbeat or the deadline reports the loss. Also calls
/// keep_pmix_connection().
void tolerate_peer_loss();

}  // namespace lockstep::comm
