<?xml version="1.0" encoding="utf-8"?>
<feed xmlns="http://www.w3.org/2005/Atom">
<id>{{ url }}feed.atom</id>
<title type="text">{{ name }} status</title>
<updated>{{ updated }}</updated>
<author><name>{{ name }}</name></author>
<link rel="self" type="application/atom+xml" href="{{ url }}feed.atom"/>
<link rel="alternate" type="text/html" href="{{ url }}"/>
{%- for entry in entries %}
<entry>
<id>{{ entry.url }}</id>
<title type="text">{{ entry.title }}</title>
<published>{{ entry.published }}</published>
<updated>{{ entry.updated }}</updated>
<link rel="alternate" type="text/html" href="{{ entry.url }}"/>
<content type="text">{{ entry.text }}</content>
</entry>
{%- endfor %}
</feed>
