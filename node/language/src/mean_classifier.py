"""A classifier that rumormill trained. It is a linear layer on the mean over a text's tokens, scaled to length √hidden.

AutoModelForSequenceClassification.from_pretrained(FOLDER, trust_remote_code=True) loads it.
"""

import torch
from transformers import BertModel, BertPreTrainedModel
from transformers.modeling_outputs import SequenceClassifierOutput


class MeanClassifier(BertPreTrainedModel):
    def __init__(self, config):
        super().__init__(config)
        self.bert = BertModel(config)
        self.bert.pooler = None
        # This layer belongs to the encoder, so that its name has the same prefix.
        self.bert.mean_classifier = torch.nn.Linear(config.hidden_size, config.num_labels)
        self.post_init()

    def forward(self, input_ids=None, attention_mask=None, labels=None, **inputs):
        states = self.bert(input_ids, attention_mask=attention_mask, **inputs)[0]
        if getattr(self.config, "classifier_pooling", "mean") == "cls":
            states = states[:, :1]
        elif attention_mask is not None:
            states = states * attention_mask[..., None].to(states.dtype)
        vectors = torch.nn.functional.normalize(states.sum(1), dim=-1) * self.config.hidden_size**0.5
        logits = self.bert.mean_classifier(vectors)
        loss = None if labels is None else torch.nn.functional.cross_entropy(logits, labels)
        return SequenceClassifierOutput(loss=loss, logits=logits)
