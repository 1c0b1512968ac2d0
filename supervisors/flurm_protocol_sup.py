"""Supervisor of the Slurm protocol layer.

Connection handlers use objects that the decoder and encoder publish, so all restart together.
"""

from flurm.otp import ONE_FOR_ALL, Child, Supervisor

SPEC = Supervisor(
    description="supervises the Slurm protocol layer",
    strategy=ONE_FOR_ALL,
    intensity=10,
    period_s=60,
    children=(
        Child("flurm_acceptor_pool", "supervisors.flurm_acceptor_pool:SPEC"),
        Child(
            "flurm_protocol_decoder", "actors.protocol_decoder:ProtocolDecoder", description="decodes Slurm messages"
        ),
        Child(
            "flurm_protocol_encoder",
            "actors.protocol_encoder:ProtocolEncoder",
            description="caches the encoded records of listings",
        ),
    ),
)
