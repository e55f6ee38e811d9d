#include "trainer/inference/trained_replica.h"

#include "trainer/builtin/graph_replica.h"
#include "trainer/external/torch_model.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer {

Replica trained_replica(const Config& config, const TrainedWeights& weights, const data::LoaderSpec& samples,
                        const models::ModuleOptions& options, const data::DataSource* evaluated) {
  const bool torch = is_torch_model(config);
  Replica replica(
      torch ? make_torch_module(config, {data::features_of(samples), evaluated}, options, weights.file)
            : make_graph_module(config, samples, options),
      options);
  for (const std::string& note :
       torch ? take_torch_notes()
             : load_trained_weights(config, weights.file, replica.module().weight_conventions(),
                                    replica.store()))
    if (weights.note) weights.note(note);
  return replica;
}

}  // namespace lockstep::trainer
