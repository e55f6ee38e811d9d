#include <cstring>
#include <span>

#include "comm/copies/host_codec.h"
#include "comm/copies/processor.h"

namespace lockstep::comm::copies {
namespace {

class HostProcessor final : public Processor {
 public:
  [[nodiscard]] bool is_immediate() const override { return true; }
  void survey(const Launch& launch) override { survey_on_host(launch); }
  void encode(const Launch& launch) override { encode_on_host(*launch.jobs); }
  void decode(const Launch& launch, int count) override {
    for (Job& each : std::span(launch.jobs, static_cast<std::size_t>(count))) decode_on_host(each);
  }
  void then(std::function<void()> work) override { work(); }
  std::function<void()> mark() override {
    return [] {};
  }
  Block allocate(std::size_t bytes, bool /*prefers_gpu*/) override {
    const auto array = std::make_shared_for_overwrite<std::uint64_t[]>((bytes + 7) / 8);
    return {.data = {array, reinterpret_cast<std::uint8_t*>(array.get())}};
  }
  void copy(const void* from, void* to, std::size_t bytes) override { std::memcpy(to, from, bytes); }
};

}  // namespace

std::unique_ptr<Processor> host_processor() { return std::make_unique<HostProcessor>(); }

}  // namespace lockstep::comm::copies
