#include "trainer/step/receipt.h"

#include <vector>

#include "core/vector/vector.h"

namespace lockstep::trainer {

Receipt::Receipt(const StepContext& site, const StepScalars* scalars)
    : site_(&site),
      scalars_(scalars),
      confirmation_(make_array(site.replica.device(), Dtype::f64, sizeof(Confirmation) / sizeof(double))) {}

/// Where the host sends the messages, it stops at the first failure.
bool Receipt::needs_votes(const comm::Collectives& among) const noexcept {
  return site_->kernels.vote != nullptr && among.size() > 1 && among.capturable();
}

bool Receipt::request(comm::Collectives& among, Stream& stream) {
  if (!needs_votes(among)) return false;
  site_->kernels.vote(confirmation(), among.size(), scalars_, stream);
  among.sum(confirmation_.span.part(0, 1), stream);
  return true;
}

void Receipt::request(std::span<const int> sends_to, std::span<const int> receives_from, Stream& stream) {
  if (!needs_votes(site_->collectives)) return;
  const std::int64_t neighbours = std::ssize(receives_from);
  if (received_.span.count < neighbours) received_ = make_array(stream.device(), Dtype::f64, neighbours);
  const FlatSpan votes = confirmation_.span.part(0, 1);
  std::vector<comm::Send> sends;
  std::vector<comm::Recv> receives;
  for (const int rank : sends_to) sends.push_back({rank, votes});
  for (const int rank : receives_from)
    receives.push_back({rank, received_.span.part(std::ssize(receives), 1)});
  site_->kernels.vote(confirmation(), static_cast<int>(neighbours) + 1, scalars_, stream);
  site_->collectives.exchange(sends, receives, stream);
  for (const comm::Recv& receive : receives) vector::add(receive.data, votes, stream);
}

void Receipt::check(std::int32_t* skip, Stream& stream) const {
  if (site_->kernels.check_votes != nullptr) site_->kernels.check_votes(confirmation(), skip, stream);
}

}  // namespace lockstep::trainer
