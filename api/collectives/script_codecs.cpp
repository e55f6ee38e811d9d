// The host's integer formats for the Python package, on the memory of its tensors.
#include "comm/compress/cpu/script_kernels.h"

using namespace lockstep;

extern "C" void lockstep_private_encode(const comm::script::Job* job) { comm::script::encode_on_host(*job); }

extern "C" void lockstep_private_decode(const comm::script::Job* job) { comm::script::decode_on_host(*job); }
