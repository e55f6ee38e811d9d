#include "job/frontend/python.h"

#include <bit>
#include <cstdint>
#include <nlohmann/json.hpp>

#include "job/frontend/abi.h"

namespace lockstep::trainer {

const PythonFrontend*& python_frontend() {
  static const PythonFrontend* frontend = nullptr;
  return frontend;
}

comm::World*& python_world() {
  static comm::World* world = nullptr;
  return world;
}

nlohmann::json call_python(const char* method, const nlohmann::json& arguments) {
  if (python_frontend() == nullptr)
    throw Error(Fault::config, "model 'torch' is not available here",
                "run `lockstep train` with a config whose model.name is torch");
  const std::string request = arguments.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
  const char* reply = "null";
  run_callback(method, [&] { return python_frontend()->call(method, request.c_str(), &reply); });
  return nlohmann::json::parse(reply);
}

const float* python_array(const nlohmann::json& address) {
  return std::bit_cast<const float*>(address.get<std::uintptr_t>());
}

}  // namespace lockstep::trainer
