"""The phases of a step whose passes run in the optimizer's closure."""

from test_run_diagnosis import VIRTUAL, about, phases, verdict


def test_time_of_a_closure_before_its_first_module_is_not_the_optimizers(scripts):
    """Lightning runs training_step() as a closure of the optimizer."""
    scripts.write(
        VIRTUAL,
        """
        class Closing(torch.optim.SGD):
            def step(self, closure):
                closure()
                spend(1)
        net = Net()
        optimizer = Closing(net.parameters(), 0.1)
        for batch in loader(15):
            optimizer.step(lambda: spend(40) and net(**batch)["loss"].backward())
        """,
    )
    scripts.run()
    assert phases(scripts, 0) == about(forward=50) and verdict(scripts)[0] != "optimizer"
