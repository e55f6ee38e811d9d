// An NCCL communicator, for the two files that implement [NCCL].
#pragma once

#include <nccl.h>

#include <memory>
#include <string>

#include "fabric.h"

struct ncclComm {
  std::string name;
  std::shared_ptr<simulated_gpu::Fabric> fabric;  ///< shared with the operations in flight
  int device = 0;
  int splits = 0;
  cudaEvent_t last_operation = nullptr;
};
