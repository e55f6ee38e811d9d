// GPUs of one node add up in memory that they map from each other, by loads and stores over NVLink
// (comm/peer): short arrays in one shot, where everyone adds all of them; long ones in two, where everyone
// adds its chunk and writes it to all; very long ones are brought and handed back by copy engines. As
// `shared`, which this is for host memory, with the same bits.
#include "comm/allreduce/peer.h"

#include "comm/allreduce/rows.h"

namespace lockstep::comm {
namespace {

constexpr Setting kPeerSettings[] = {
    {"one_shot", SettingType::integer, "65536",
     "use one-shot all-reduce, which saves a barrier, when a rank reads at most this many elements from "
     "other ranks",
     "[0,131072]"},
    {"copies_from", SettingType::integer, "8388608",
     "minimum array size in elements for using the GPU copy engines in both phases; they saturate the links "
     "and leave the SMs free",
     "[0,inf)"},
    {"blocks", SettingType::integer, "64", "number of thread blocks (SMs) used by the two-shot all-reduce",
     "[1,128]"},
};

class Peer final : public DerivedSchedule {
 public:
  Peer(std::unique_ptr<Schedule> plans, const PeerSums& sums)
      : DerivedSchedule(std::move(plans)), sums_(sums) {}

  std::string_view name() const noexcept override { return "peer all-reduce"; }
  bool shared() const noexcept override { return true; }
  bool layout_invariant() const noexcept override { return base().layout_invariant(); }
  const PeerSums* peer() const noexcept override { return &sums_; }

 private:
  PeerSums sums_;
};

}  // namespace

std::unique_ptr<Schedule> make_peer(const Options& options) {
  return std::make_unique<Peer>(make_shared_plans(options.integer("one_shot")),
                                PeerSums{.copies_from = options.integer("copies_from"),
                                         .blocks = static_cast<int>(options.integer("blocks"))});
}

std::span<const Setting> peer_settings() noexcept { return kPeerSettings; }

}  // namespace lockstep::comm
