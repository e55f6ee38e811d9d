// How the Python package uses an object of the library: see python/lockstep/_base/native.py.
#pragma once

#include <nlohmann/json.hpp>
#include <string>
#include <string_view>
#include <utility>

#include "api/call.h"
#include "core/error.h"

namespace lockstep::api {

/// Points `*reply` to the text of `answer`, which is valid until this thread's next reply.
inline void send_reply(const nlohmann::json& answer, const char** reply) {
  thread_local std::string text;
  text = answer.dump();
  *reply = text.c_str();
}

[[nodiscard]] inline Error unknown_call(std::string_view call) {
  return {Fault::internal, "the library has no call '" + std::string(call) + "'",
          "use the Python package and the library of the same release"};
}

/// Executes a call with a JSON request, and returns its status. The call "open" creates `*object` from the
/// request, and "close" deletes it. `Object::answer()` gets all other calls. Only those have a reply, because
/// Python's garbage collector may close an object before the previous reply has been read.
template <typename Object>
[[nodiscard]] int ask_object(Object** object, std::string_view call, const char* request,
                             const char** reply) {
  return guarded([&] {
    if (call == "open") {
      *object = new Object(nlohmann::json::parse(request));
    } else if (call == "close") {
      delete std::exchange(*object, nullptr);
    } else {
      require_argument(*object, "object");
      send_reply((*object)->answer(call, nlohmann::json::parse(request)), reply);
    }
  });
}

}  // namespace lockstep::api
