// Versions, and the translation of exceptions into status codes.
#include <new>

#include "api/call.h"
#include "comm/collectives.h"
#include "job/frontend/abi.h"

namespace lockstep::api {

// The C header cannot use Fault, so it repeats the codes.
static_assert(LOCKSTEP_ERROR_CONFIG == static_cast<int>(Fault::config));
static_assert(LOCKSTEP_ERROR_DATA == static_cast<int>(Fault::data));
static_assert(LOCKSTEP_ERROR_COMMUNICATION == static_cast<int>(Fault::communication));
static_assert(LOCKSTEP_ERROR_DEVICE == static_cast<int>(Fault::device));
static_assert(LOCKSTEP_ERROR_CHECKPOINT == static_cast<int>(Fault::checkpoint));
static_assert(LOCKSTEP_ERROR_DIVERGED == static_cast<int>(Fault::diverged));
static_assert(LOCKSTEP_ERROR_INTERNAL == static_cast<int>(Fault::internal));
static_assert(LOCKSTEP_ERROR_BUSY == static_cast<int>(Fault::busy));
static_assert(LOCKSTEP_ERROR_UNFIT == static_cast<int>(Fault::unfit));

int guarded(const std::function<void()>& body) noexcept {
  try {
    body();
    return LOCKSTEP_OK;
  } catch (const comm::SharedError& error) {
    return lockstep_fail(error.exit_code(), (error.origin() + ": " + error.what()).c_str(),
                         error.hint().c_str());
  } catch (const Error& error) {
    return lockstep_fail(error.exit_code(), error.what(), error.hint().c_str());
  } catch (const std::bad_alloc&) {
    return lockstep_fail(LOCKSTEP_ERROR_DEVICE, "out of memory", nullptr);
  } catch (const std::exception& error) {
    return lockstep_fail(LOCKSTEP_ERROR_INTERNAL, error.what(), nullptr);
  } catch (...) {
    return lockstep_fail(LOCKSTEP_ERROR_INTERNAL, "a callback threw an exception", nullptr);
  }
}

void require_argument(const void* argument, const char* name) {
  if (argument == nullptr) throw Error(Fault::config, std::string(name) + " is NULL");
}

}  // namespace lockstep::api

int lockstep_abi_version() { return LOCKSTEP_ABI_VERSION; }
const char* lockstep_version() { return LOCKSTEP_VERSION; }
const char* lockstep_error_message() { return lockstep::trainer::last_api_error().what(); }
const char* lockstep_error_hint() { return lockstep::trainer::last_api_error().hint().c_str(); }

int lockstep_fail(int status, const char* message, const char* hint) {
  lockstep::trainer::last_api_error() = lockstep::Error(
      lockstep::Fault::internal, message == nullptr ? "" : message, hint == nullptr ? "" : hint);
  return status;
}
