// Reading checkpoints and weight files.
#include "api/call.h"
#include "job/frontend/abi.h"
#include "trainer/weights/weight_file.h"

int lockstep_read_weights(const char* path, int (*visit)(void* self, const lockstep_tensor* tensor),
                          void* self) {
  using namespace lockstep;
  return api::guarded([&] {
    api::require_argument(path, "path");
    api::require_argument(reinterpret_cast<const void*>(visit), "visit");
    const trainer::WeightFile file = trainer::open_weights(path);
    for (const auto& [name, stored] : file.tensors) {
      if (!stored.read) continue;
      const std::vector<float> values = stored.read();
      const lockstep_tensor tensor{name.c_str(), LOCKSTEP_F32, stored.shape.rank(),
                                   stored.shape.extents().data(), values.data()};
      trainer::run_callback("visit", [&] { return visit(self, &tensor); });
    }
  });
}
