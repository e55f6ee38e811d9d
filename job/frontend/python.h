// The connection to the Python package (python/lockstep/_train/frontend.py). Python loads liblockstep and
// runs the command in it, so nothing links to libpython or libtorch. Training uses the public callbacks;
// everything else is a JSON request. Both sides must be of the same release.
#pragma once

#include <nlohmann/json_fwd.hpp>
#include <string>

#include "include/lockstep/model.h"

namespace lockstep::comm {
class World;
}

namespace lockstep::trainer {

struct PythonFrontend {
  const char* program;  ///< the path of the `lockstep` executable
  /// Thread-safe. The reply is valid until the thread's next call.
  int (*call)(const char* method, const char* arguments, const char** reply);
  const lockstep_model* model;
  const lockstep_data* data;  ///< without the numbers of samples
};

/// Null unless this process is Python.
[[nodiscard]] const PythonFrontend*& python_frontend();

/// The ranks that train the Python model, for its own collectives; null outside training.
[[nodiscard]] comm::World*& python_world();

/// Calls a method of the frontend with keyword arguments. Throws what it raises.
nlohmann::json call_python(const char* method, const nlohmann::json& arguments);

/// The f32 array whose address is in a reply; valid until the next call.
[[nodiscard]] const float* python_array(const nlohmann::json& address);

}  // namespace lockstep::trainer
