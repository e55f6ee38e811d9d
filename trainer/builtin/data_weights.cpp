#include "trainer/builtin/data_weights.h"

#include <cstring>

#include "data/loader/sample_inputs.h"
#include "models/graph/whitening.h"

namespace lockstep::trainer {

void initialise_from_data(const models::Graph& graph, ParameterStore& store, const data::Dataset& dataset,
                          const Options& data_settings, comm::Control& control) {
  const std::int64_t samples = models::samples_to_whiten(graph);
  if (samples == 0) return;
  if (control.rank() == 0)
    models::whiten_inputs(graph, data::evenly_spaced_inputs(dataset, data_settings, samples), store);
  for (const models::ParameterSpec& spec : graph.parameters()) {
    if (spec.init.kind != models::Init::Kind::whitening) continue;
    std::vector<float> values = store.read(spec.name);
    const std::string mine(reinterpret_cast<const char*>(values.data()), values.size() * sizeof(float));
    std::memcpy(values.data(), control.broadcast(mine).data(), mine.size());
    store.write(spec.name, values);
  }
}

}  // namespace lockstep::trainer
